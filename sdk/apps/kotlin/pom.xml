<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>concordat</groupId>
  <artifactId>concordat-client</artifactId>
  <version>0.2.0</version>
  <description>MLS, DeMLS and DiMLS groups over Concordat</description>
  <licenses>
    <license><name>MIT OR Apache-2.0</name></license>
  </licenses>

  <properties>
    <kotlin.version>2.5.0</kotlin.version>
    <!-- The oldest Kotlin that apps may use. -->
    <kotlin.compiler.languageVersion>2.4</kotlin.compiler.languageVersion>
    <kotlin.compiler.apiVersion>2.4</kotlin.compiler.apiVersion>
    <!-- Android gets the same classes. An app also cannot inline functions, such as `use`, that are compiled for a newer target than its own. -->
    <kotlin.compiler.jvmTarget>11</kotlin.compiler.jvmTarget>
    <!-- Nothing is left running. -->
    <kotlin.compiler.daemon>false</kotlin.compiler.daemon>
    <project.build.sourceEncoding>UTF-8</project.build.sourceEncoding>
  </properties>

  <dependencies>
    <dependency>
      <groupId>org.jetbrains.kotlin</groupId>
      <artifactId>kotlin-stdlib</artifactId>
      <version>${kotlin.version}</version>
    </dependency>
    <dependency>
      <groupId>org.jetbrains.kotlinx</groupId>
      <artifactId>kotlinx-coroutines-core-jvm</artifactId>
      <version>1.11.0</version>
    </dependency>
    <dependency>
      <groupId>net.java.dev.jna</groupId>
      <artifactId>jna</artifactId>
      <version>5.19.1</version>
    </dependency>
  </dependencies>

  <!-- `build.sh` puts the sources and the library there. -->
  <build>
    <sourceDirectory>made/sources</sourceDirectory>
    <resources>
      <resource><directory>made/resources</directory></resource>
    </resources>
    <plugins>
      <plugin>
        <artifactId>maven-enforcer-plugin</artifactId>
        <version>3.8.0</version>
        <executions>
          <execution>
            <goals><goal>enforce</goal></goals>
            <configuration>
              <rules>
                <requireJavaVersion><version>25</version></requireJavaVersion>
                <requireMavenVersion><version>3.10</version></requireMavenVersion>
              </rules>
            </configuration>
          </execution>
        </executions>
      </plugin>
      <plugin>
        <groupId>org.jetbrains.kotlin</groupId>
        <artifactId>kotlin-maven-plugin</artifactId>
        <version>${kotlin.version}</version>
        <executions>
          <execution><goals><goal>compile</goal></goals></execution>
        </executions>
      </plugin>
    </plugins>
  </build>
</project>
